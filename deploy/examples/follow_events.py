#!/usr/bin/env python3
"""Keeps a copy of a Selvedge cluster's users and groups in a JSON file. See docs/how-to/follow-events.md."""

import argparse
import itertools
import json
import logging
import ssl
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# A broker that has died looks like one without news, so try the next one after this long.
SILENCE_S = 30
RETRY_S = 1


@dataclass
class Copy:
    """Users, groups and each group's members by ID, as of a position in the event log."""

    position: str | None = None
    users: dict[str, Json] = field(default_factory=dict)
    groups: dict[str, Json] = field(default_factory=dict)
    members: dict[str, set[str]] = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path) -> "Copy":
        saved = json.loads(path.read_text())
        members = {group: set(users) for group, users in saved["members"].items()}
        return cls(saved["position"], saved["users"], saved["groups"], members)

    def save(self, path: Path) -> None:
        """Replaces the file at once, so that data and position always match."""
        new = path.with_name(path.name + ".new")
        new.write_text(json.dumps(vars(self), default=sorted))
        new.replace(path)

    def apply(self, event: str, row: Json) -> None:
        match event, row.get("table"):
            case "user.put", _:
                # `groups` would go stale: `members.changed` does not repeat the user.
                self.users[row["id"]] = {name: value for name, value in row.items() if name != "groups"}
            case "group.put", _:
                self.groups[row["id"]] = row
                self.members.setdefault(row["id"], set())
            case "members.changed", _:
                # A null ID is a user whom a later event deletes.
                self.members[row["group"]].update(filter(None, row["added_ids"]))
                self.members[row["group"]].difference_update(row["removed_ids"])
            case "deleted", "user":
                del self.users[row["id"]]
                for users in self.members.values():
                    users.discard(row["id"])
            case "deleted", "group":
                del self.groups[row["id"]], self.members[row["id"]]


@dataclass
class Broker:
    url: str
    token_file: Path
    tls: ssl.SSLContext

    def lines(self, route: str) -> Iterator[Json]:
        # Read each time, because a restore revokes every token.
        headers = {"Authorization": f"Bearer {self.token_file.read_text().strip()}"}
        request = urllib.request.Request(f"{self.url}/api/v1/{route}", headers=headers)
        with urllib.request.urlopen(request, timeout=SILENCE_S, context=self.tls) as response:
            for line in map(json.loads, response):
                if "error" in line:
                    raise ConnectionError(f"{line['code']}: {line['error']}")
                yield line


def snapshot(broker: Broker) -> Copy:
    copy = Copy()
    for line in broker.lines("events/snapshot"):
        if "bookmark" in line:
            copy.position = line["bookmark"]
            logging.info("read a snapshot at %s", copy.position)
            return copy
        copy.apply(line["event"], line["row"])
    raise ConnectionError("the snapshot is incomplete")


def follow(broker: Broker, copy: Copy, path: Path) -> None:
    epoch, seq = str(copy.position).split("-")
    command: list[Json] = []
    for line in broker.lines(f"events?follow=true&from={epoch}-{int(seq) + 1}"):
        if "bookmark" in line:
            copy.save(path)
            continue
        command.append(line)
        if line["last"]:
            for event in command:
                copy.apply(event["event"], event["row"])
            copy.position = line["id"]
            command.clear()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("urls", nargs="+", metavar="URL", help="web listener of each broker")
    parser.add_argument("--token-file", type=Path, required=True, help="file with an auditor's API token")
    parser.add_argument("--ca-file", help="output of `selvedge ca export` (default: the system's CAs)")
    parser.add_argument("--output", type=Path, required=True, help="the copy; an existing one is continued")
    args = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    tls = ssl.create_default_context(cafile=args.ca_file)
    copy = Copy.load(args.output) if args.output.exists() else Copy()
    for url in itertools.cycle(args.urls):
        broker = Broker(url.rstrip("/"), args.token_file, tls)
        try:
            if copy.position is None:
                copy = snapshot(broker)
            follow(broker, copy, args.output)
        except urllib.error.HTTPError as error:
            logging.warning("%s: %s", url, error)
            if error.code == HTTPStatus.GONE:
                # The events were compacted, or the cluster was restored.
                copy = Copy()
        except TimeoutError:
            logging.debug("%s: no events for %d s", url, SILENCE_S)
        except (OSError, HTTPException, json.JSONDecodeError) as error:
            logging.warning("%s: %s", url, error)
        time.sleep(RETRY_S)


if __name__ == "__main__":
    main()
