#!/bin/sh
# Stops the services, unless this is an upgrade. Configuration, data and users stay, even after a purge.
set -eu
# dpkg says `remove`; rpm says how many versions remain.
case "${1:-}" in remove | 0) ;; *) exit 0 ;; esac
if [ -d /run/systemd/system ]; then systemctl stop 'selvedge-client@*.service' || true; fi
rm -f /etc/systemd/system/multi-user.target.wants/selvedge-client@*.service
for role in client agent portal gateway connector broker; do
  if [ -d /run/systemd/system ]; then systemctl stop "selvedge-$role.service" || true; fi
  if command -v systemctl >/dev/null; then systemctl --quiet disable "selvedge-$role.service" || true; fi
done
