# The settings that the services of the other files extend.
services:
  selvedge:
    image: ${SELVEDGE_IMAGE:-localhost/selvedge:latest}
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    tmpfs: ["/tmp:mode=1777"]
    # Sessions get 20 seconds to end.
    stop_grace_period: 30s
    healthcheck:
      test: [CMD, selvedge, container, ready]
      interval: 10s
      timeout: 5s
      start_period: 1m
