"""Validates OCSF events, one JSON object per line on stdin, against the published schema of their version.

Run it with `$(scripts/tool ocsf-json-schema) validate.py < events.jsonl`. Prints what is wrong, and exits with 1 if
anything is. An argument such as `1.5.0` replaces the version that the events name.

The package makes JSON Schemas but does not apply them, so `check` implements the keywords that they use and stops on
any other. Stricter than the schemas, it also rejects deprecated attributes, integers of more than 64 bits, enum captions
that differ from the schema's, and profiles that the class does not have.
"""

import functools
import json
import re
import sys

from ocsf_json_schema import OcsfJsonSchemaEmbedded, get_ocsf_schema

TYPES = {"object": dict, "array": list, "string": str, "integer": int, "number": (int, float), "boolean": bool,
         "null": type(None)}
ANNOTATIONS = {"$schema", "$id", "$defs", "title"}


def has_type(value, name):
    return isinstance(value, TYPES[name]) and (name == "boolean" or not isinstance(value, bool))


def check(value, schema, root, path):
    """Yields what is wrong with a value."""
    names = schema.get("type", [])
    names = [names] if isinstance(names, str) else names
    if names and not any(has_type(value, name) for name in names):
        yield f"{path}: {value!r} is not of type {' or '.join(names)}"
        return
    if isinstance(value, int) and abs(value) >= 2**63:
        yield f"{path}: {value} does not fit in 64 bits"
    for keyword, rule in schema.items():
        if keyword in ANNOTATIONS or keyword == "type":
            continue
        elif keyword == "$ref":
            yield from check(value, root["$defs"][rule.removeprefix("#/$defs/")], root, path)
        elif keyword == "deprecated":
            yield f"{path}: deprecated"
        elif keyword == "enum" and value not in rule or keyword == "const" and value != rule:
            yield f"{path}: {value!r} is not in {rule}"
        elif keyword == "pattern" and not re.search(rule, value):
            yield f"{path}: {value!r} does not match {rule[:40]}.."
        elif keyword == "maxLength" and len(value) > rule:
            yield f"{path}: longer than {rule} characters"
        elif keyword == "minimum" and value < rule or keyword == "maximum" and value > rule:
            yield f"{path}: {value} is out of range"
        elif keyword == "items":
            for index, item in enumerate(value):
                yield from check(item, rule, root, f"{path}[{index}]")
        elif keyword == "properties":
            for name in value.keys() & rule.keys():
                yield from check(value[name], rule[name], root, f"{path}.{name}")
        elif keyword == "additionalProperties" and not rule:
            yield from (f"{path}.{name}: unknown attribute" for name in value.keys() - schema["properties"].keys())
        elif keyword == "required":
            yield from (f"{path}.{name}: missing" for name in rule if name not in value)
        elif keyword in ("anyOf", "oneOf"):
            matches = sum(not any(check(value, option, root, path)) for option in rule)
            if matches == 0 or keyword == "oneOf" and matches > 1:
                yield f"{path}: needs {'one' if keyword == 'oneOf' else 'some'} of {rule}"
        elif keyword not in ("enum", "const", "pattern", "maxLength", "minimum", "maximum", "additionalProperties"):
            raise NotImplementedError(f"JSON Schema keyword `{keyword}`")


def check_captions(value, attributes, objects, path):
    """Yields captions that are not those of the enum values beside them."""
    for name, item in value.items():
        attribute = attributes.get(name, {})
        enum, sibling = attribute.get("enum", {}), attribute.get("sibling")
        if str(item) in enum and sibling:
            caption, expected = value.get(sibling), enum[str(item)]["caption"]
            other = item == 99 and name.endswith("_id")  # The source names these itself.
            if not caption if other else caption not in (None, expected):
                yield f"{path}.{sibling}: {caption!r} does not go with {name} {item} ({expected})"
        if attribute.get("object_type") in objects:
            for part in item if isinstance(item, list) else [item]:
                yield from check_captions(part, objects[attribute["object_type"]]["attributes"], objects, f"{path}.{name}")


@functools.cache
def load(version):
    return OcsfJsonSchemaEmbedded(get_ocsf_schema(version))


@functools.cache
def class_schema(version, name, profiles):
    return load(version).get_class_schema(name, list(profiles))


def errors(event):
    metadata = event["metadata"]
    version = sys.argv[1] if len(sys.argv) > 1 else metadata["version"]
    raw = load(version).schema.schema
    name = load(version).lookup_class_name_from_uid(event["class_uid"])
    definition = raw["classes"][name]
    profiles = metadata.get("profiles", [])
    yield from (f"class {name} has no profile `{profile}`" for profile in set(profiles) - set(definition["profiles"]))
    schema = class_schema(version, name, tuple(profiles))
    wrong = list(check(event, schema, schema, "event"))
    yield from wrong
    if not wrong:
        yield from check_captions(event, definition["attributes"], raw["objects"], "event")
        if event["type_uid"] != event["class_uid"] * 100 + event["activity_id"]:
            yield "event.type_uid: does not go with class_uid and activity_id"


def main():
    lines = failed = 0
    for lines, line in enumerate(sys.stdin, 1):
        try:
            wrong = list(errors(json.loads(line)))
        except (KeyError, OSError, TypeError, ValueError) as error:
            wrong = [f"not an OCSF event: {error!r}"]
        failed += bool(wrong)
        for error in wrong:
            print(f"line {lines}: {error}")
    print(f"{lines} events, {failed} invalid", file=sys.stderr)
    sys.exit(failed > 0 or lines == 0)


if __name__ == "__main__":
    main()
