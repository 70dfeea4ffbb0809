#!/usr/bin/env bash
# Builds a base image for docker/Dockerfile from Debian packages, for hosts that cannot pull python:3.14-slim:
#
#     docker/base-image.sh [NAME]          (`make base-image`)
#
# Needs mmdebstrap, a Docker engine and a Debian mirror. On a Debian host it uses the host's mirror. The host's
# configuration is not copied into the image.
set -euo pipefail
name=${1:-mufakat-base:local}
# The first release of Debian that has Python 3.14.
release=forky

fail() { echo "$1" >&2; exit 1; }
command -v mmdebstrap > /dev/null || fail "mmdebstrap is missing. On Debian: apt-get install mmdebstrap."
docker version > /dev/null 2>&1 || fail "No Docker engine answers. \`docker version\` says why."

# One line for each Debian archive that apt uses on this host. If there are none, mmdebstrap uses its defaults.
mapfile -t sources < <(apt-get indextargets --format '$(ORIGIN) $(CODENAME) $(REPO_URI)' 'Created-By: Packages' 2> /dev/null |
  awk -v release="$release" '$1 == "Debian" { sub(/^[a-z]+/, release, $2); print "deb", $3, $2, "main" }' | sort --unique)

# The image gets the public mirrors, because the address of the host's mirror may be secret.
usual="deb http://deb.debian.org/debian $release main"

log=$(mktemp)
trap 'rm -f "$log"' EXIT
echo "Building $name from Debian's packages. This takes a minute."
mmdebstrap --quiet --variant=minbase --include=python3,python3-venv,ca-certificates --dpkgopt=force-unsafe-io \
  --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
  --customize-hook="echo '$usual' > \"\$1/etc/apt/sources.list\"" \
  --customize-hook='rm --force "$1/etc/resolv.conf" "$1/etc/hostname"' \
  "$release" - "${sources[@]}" 2> "$log" | docker import --change 'CMD ["python3"]' - "$name" > /dev/null ||
  fail "$(tail -n 5 "$log")
The base image build failed. The last lines of mmdebstrap are above. Can this machine reach a Debian mirror?"
echo "Done. Use the image with MUFAKAT_BASE_IMAGE=$name, for example: MUFAKAT_BASE_IMAGE=$name make up MODE=docker"
