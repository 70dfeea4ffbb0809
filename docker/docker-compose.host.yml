# One node with all three services. The other nodes run on other hosts (docs/operate/deployment.md).
#
#     docker compose -f docker-compose.host.yml up --build --detach
#
# The settings are in /etc/mufakat.env, and optional certificates are in /etc/mufakat. Compose interpolates the
# settings, so a value that contains $ needs single quotes. The node uses the host network, so a firewall must
# restrict port 18000 to the other nodes.

services:
  mufakat:
    image: mufakat:local
    build:
      context: ..
      dockerfile: docker/Dockerfile
      args:
        MUFAKAT_BASE_IMAGE: ${MUFAKAT_BASE_IMAGE:-python:3.14-slim}
        MUFAKAT_VERSION: ${MUFAKAT_VERSION:-}
        MUFAKAT_REVISION: ${MUFAKAT_REVISION:-unknown}
        MUFAKAT_SOURCE: ${MUFAKAT_SOURCE:-unknown}
    network_mode: host
    env_file: /etc/mufakat.env
    # Restarts after a reboot, but not after `docker compose stop`.
    restart: unless-stopped
    stop_grace_period: 20s
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes:
      - data:/var/lib/mufakat
      - /etc/mufakat:/etc/mufakat:ro
    logging:
      driver: json-file
      options:
        max-size: 16m
        max-file: "2"

volumes:
  data:
