"""Prints the Sigma rules of a directory that match the audit records on stdin, one file name per line.

Run it with `$(scripts/tool pysigma) sigma_rules.py deploy/sigma < records.jsonl`.
Fails if pySigma finds fault with a rule.
"""

import json
import re
import sqlite3
import sys
from pathlib import Path

from sigma.backends.sqlite import sqliteBackend
from sigma.collection import SigmaCollection
from sigma.validation import SigmaValidator
from sigma.validators.core import validators


def flattened(value, path=()):
    """Yields the dotted name and value of each field. A list of texts becomes one text."""
    if isinstance(value, dict):
        for name, field in value.items():
            yield from flattened(field, (*path, name))
    else:
        yield ".".join(path), json.dumps(value) if isinstance(value, list) else value


def rows(line):
    """Yields a row for each changed object, as a SIEM matches any element of a list."""
    for change in line["record"].get("changes") or [{}]:
        yield dict(flattened({**line, "record": {**line["record"], "changes": change}}))


def main():
    files = sorted(Path(sys.argv[1]).glob("*.yml"))
    # The validators of tags download their lists.
    offline = [check for check in validators.values() if not check.__module__.endswith(".tags")]
    if issues := SigmaValidator(offline).validate_rules(SigmaCollection.load_ruleset(files)):
        sys.exit("\n".join(map(str, issues)))
    named = {field for file in files for field in re.findall(r"record(?:\.\w+)+", file.read_text())}
    columns = ["stream", "time_ms", *named]
    database = sqlite3.connect(":memory:")
    database.execute(f"CREATE TABLE logs ({', '.join(f'`{name}`' for name in columns)})")
    values = ([row.get(name) for name in columns] for line in sys.stdin for row in rows(json.loads(line)))
    database.executemany(f"INSERT INTO logs VALUES ({', '.join('?' * len(columns))})", values)
    for file in files:
        backend = sqliteBackend(timestamp_field="time_ms", timestamp_format="unix_ms")
        [query] = backend.convert(SigmaCollection.load_ruleset([file]))
        if database.execute(query).fetchone():
            print(file.stem)


if __name__ == "__main__":
    main()
