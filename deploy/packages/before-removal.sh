#!/bin/sh
# Stops the services, unless this is an upgrade. Configuration, data and users stay, even after a purge.
set -eu
# dpkg says `remove`; rpm says how many versions remain.
case "${1:-}" in remove | 0) ;; *) exit 0 ;; esac
for role in client sync; do
  if [ -d /run/systemd/system ]; then systemctl stop "selvedge-$role@*.service" || true; fi
  rm -f /etc/systemd/system/multi-user.target.wants/selvedge-"$role"@*.service
done
for unit in update.path client.service exit-block.service agent.service portal.service gateway.service connector.service broker.service; do
  if [ -d /run/systemd/system ]; then systemctl stop "selvedge-$unit" || true; fi
  if command -v systemctl >/dev/null; then systemctl --quiet disable "selvedge-$unit" || true; fi
done
# An agent's enforcement outlasts its service.
if [ -e /etc/selvedge/agent.toml ]; then /usr/bin/selvedge agent restore || true; fi
# The block of `client up --exit` outlasts the client.
if command -v nft >/dev/null; then nft delete table inet selvedge-exit 2>/dev/null || true; fi
if command -v ip >/dev/null; then
  for family in -4 -6; do ip "$family" rule delete priority 9400 lookup 94 2>/dev/null || true; done
fi
