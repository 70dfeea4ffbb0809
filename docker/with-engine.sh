#!/usr/bin/env bash
# Runs a command with a Docker engine. If no engine is running, the script starts one and stops it afterwards.
#
#     docker/with-engine.sh make up MODE=docker
#
# Installing and starting an engine needs root on a Debian-like host. If that fails, the script prints the reason and
# still runs the command. It never starts an engine that would restart unrelated containers.
set -uo pipefail
log=$(mktemp)
engine=""
containers=/var/lib/docker/containers

answers() { docker version > /dev/null 2>&1; }

has_compose() { docker compose version > /dev/null 2>&1 || docker-compose version > /dev/null 2>&1; }

# Checks for containers that an engine would restart automatically. This project's containers are not among them.
has_others() {
  grep -qsE '"RestartPolicy":\{"Name":"(always|unless-stopped|on-failure)"' "$containers"/*/hostconfig.json
}

install_engine() {
  command -v dockerd > /dev/null && command -v mmdebstrap > /dev/null && has_compose && return
  echo "Installing a Docker engine from Debian's packages."
  # --no-remove prevents apt from removing another engine, such as Docker's own packages.
  apt-get update > "$log" 2>&1 && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
    --no-remove -o DPkg::Lock::Timeout=120 docker.io docker-compose iptables mmdebstrap > "$log" 2>&1
}

start_engine() {
  # On a host with a service manager, the installation has already started the engine.
  answers && return
  # The new session keeps Ctrl-C away from the engine, so that the command can still remove its containers.
  setsid dockerd > "$log" 2>&1 &
  engine=$!
  for _ in $(seq 60); do
    answers && return
    kill -0 "$engine" 2> /dev/null || return 1
    sleep 0.5
  done
  return 1
}

end_engine() {
  if [ -n "$engine" ]; then
    kill "$engine" 2> /dev/null
    wait "$engine"
  fi
  rm -f "$log"
}
trap end_engine EXIT

if ! answers; then
  if [ "$(id -u)" != 0 ] || ! command -v apt-get > /dev/null; then
    echo "No Docker engine answers. Installing one needs root on a Debian-like host."
  elif has_others; then
    echo "The Docker engine is stopped. Starting it would restart unrelated containers, so start it yourself."
  elif ! install_engine; then
    echo "A Docker engine could not be installed: $(tail -n 1 "$log")"
  elif ! start_engine; then
    echo "A Docker engine could not be started: $(tail -n 1 "$log")"
  fi
fi

if [ -z "$engine" ]; then
  end_engine
  exec "$@"
fi

# The engine must outlive the command, also after a signal. Bash handles signals only while it waits for a background
# command. The terminal sends Ctrl-C to the command itself.
(trap - INT QUIT; exec "$@") <&0 &
command=$!
trap : INT
trap 'kill "$command" 2> /dev/null' TERM HUP
while wait "$command"; status=$?; kill -0 "$command" 2> /dev/null; do :; done
exit "$status"
