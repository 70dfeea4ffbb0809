#!/usr/bin/env bash
# Runs the tests of this folder, as `make test-docker` does. If the base image is missing, the script builds it from
# Debian's packages, so no registry is needed. Without an engine or an image, the tests are skipped with the reason.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
made_here=mufakat-base:local

has_image() { docker image inspect "$1" > /dev/null 2>&1; }

if docker version > /dev/null 2>&1 && [ -z "${MUFAKAT_BASE_IMAGE:-}" ] && ! has_image python:3.14-slim; then
  if make --silent docker/wheels/pip.conf && { has_image "$made_here" || docker/base-image.sh "$made_here"; }; then
    export MUFAKAT_BASE_IMAGE=$made_here
  fi
fi
exec .venv/bin/python -m pytest -r s tests/docker
