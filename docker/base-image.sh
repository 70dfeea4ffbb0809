#!/usr/bin/env bash
# Builds a base image for docker/Dockerfile, for hosts that cannot pull python:3.14-slim:
#
#     docker/base-image.sh [NAME]          (`make base-image`)
#
# Needs mmdebstrap, micromamba, a Docker engine and a Debian mirror. On a Debian host it uses the host's mirror. The
# host's configuration is not copied into the image. Python comes from conda-forge, because Debian's is too old.
set -euo pipefail
name=${1:-mufakat-base:local}
release=trixie
python=$(cat "$(dirname "$0")/../.python-version")

fail() { echo "$1" >&2; exit 1; }
command -v mmdebstrap > /dev/null || fail "mmdebstrap is missing. On Debian: apt-get install mmdebstrap."
command -v micromamba > /dev/null || fail "micromamba is missing. See https://mamba.readthedocs.io."
docker version > /dev/null 2>&1 || fail "No Docker engine answers. \`docker version\` says why."

# One line for each Debian archive that apt uses on this host. If there are none, mmdebstrap uses its defaults.
mapfile -t sources < <(apt-get indextargets --format '$(ORIGIN) $(CODENAME) $(REPO_URI)' 'Created-By: Packages' 2> /dev/null |
  awk -v release="$release" '$1 == "Debian" { sub(/^[a-z]+/, release, $2); print "deb", $3, $2, "main" }' | sort --unique)

# The image gets the public mirrors, because the address of the host's mirror may be secret.
usual="deb http://deb.debian.org/debian $release main"

work=$(mktemp --directory)
log=$work/log
trap 'rm -rf "$work"' EXIT
echo "Building $name from the packages of Debian and conda-forge. This takes a minute."
micromamba create --yes --quiet --always-copy --prefix "$work/python" --relocate-prefix /opt/python \
  --override-channels --channel conda-forge "python=$python" > /dev/null || fail "Python $python could not be installed."
# These records contain the host's paths and mirror.
rm -r "$work/python/conda-meta"
mmdebstrap --quiet --variant=minbase --include=ca-certificates --dpkgopt=force-unsafe-io \
  --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
  --customize-hook="echo '$usual' > \"\$1/etc/apt/sources.list\"" \
  --customize-hook="copy-in $work/python /opt" \
  --customize-hook='rm --force "$1/etc/resolv.conf" "$1/etc/hostname"' \
  "$release" - "${sources[@]}" 2> "$log" |
  docker import --change 'CMD ["python3"]' --change 'ENV PATH=/opt/python/bin:/usr/sbin:/usr/bin' - "$name" > /dev/null ||
  fail "$(tail -n 5 "$log")
The base image build failed. The last lines of mmdebstrap are above. Can this machine reach a Debian mirror?"
echo "Done. Use the image with MUFAKAT_BASE_IMAGE=$name, for example: MUFAKAT_BASE_IMAGE=$name make up MODE=docker"
