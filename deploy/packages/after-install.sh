#!/bin/sh
# Starts nothing. After an upgrade, restarts the services that are running.
set -eu
if command -v systemd-sysusers >/dev/null; then systemd-sysusers selvedge.conf; fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  for role in broker connector gateway portal agent client; do
    systemctl try-restart "selvedge-$role.service" || echo "selvedge-$role did not restart: see its journal" >&2
  done
fi
