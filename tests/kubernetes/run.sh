#!/usr/bin/env bash
# Runs the tests of this folder, as `make test-kubernetes` does. Further arguments go to pytest.
#
#     CONTEXT      the kubectl context of a test cluster. Without it, the script starts its own (sandbox.sh).
#     LOAD         with CONTEXT: a command that gives the cluster an image, such as "kind load docker-image"
#     REPOSITORY   the name of the images, for LOAD="docker push"
#
# The tests never use the current context. They create and delete namespaces whose names begin with mufakat-test-.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
sandbox=tests/kubernetes/sandbox.sh
repository=${REPOSITORY:-mufakat-test}
release=0.5.0+e756e411
base=${MUFAKAT_BASE_IMAGE:-python:3.14-slim}

fail() { echo "$1" >&2; exit 1; }
has_image() { docker image inspect "$1" > /dev/null 2>&1; }

[ -z "${CONTEXT:-}" ] || [ -n "${LOAD:-}" ] || fail 'With CONTEXT, also set LOAD, such as LOAD="kind load docker-image".'
docker version > /dev/null 2>&1 || fail "The images need a Docker engine. \`docker version\` says why none answers."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

if [ -z "${MUFAKAT_BASE_IMAGE:-}" ] && ! has_image "$base"; then
  base=mufakat-base:local
  make --silent docker/wheels/pip.conf
  has_image "$base" || docker/base-image.sh "$base"
fi

# Prints the tag of the new image. It depends on the content, so that no host uses an older image.
build() {
  id=$(docker build --quiet --network host --file "$1/docker/Dockerfile" --build-arg "MUFAKAT_BASE_IMAGE=$base" \
    --build-arg "MUFAKAT_VERSION=$2" "$1") || return
  docker tag "$id" "$repository:test-${id:7:12}" && echo "test-${id:7:12}"
}

echo "Building the images."
version=$(.venv/bin/python clients/python/mufakat_cli/version.py)
current=$(build . "$version")
next=$(build . "${version%%+*}+next")
checkout=$work/released
mkdir "$checkout"
git archive "${release#*+}" | tar --extract --directory "$checkout"
if [ -e docker/wheels/pip.conf ]; then
  # The release's own Makefile may fetch wheels for another Python than that of our base image.
  .venv/bin/python -m pip download --quiet --disable-pip-version-check --only-binary :all: --require-hashes \
    --dest "$checkout/docker/wheels" --requirement "$checkout/release/requirements/run.txt"
  cp docker/wheels/pip.conf "$checkout/docker/wheels/"
fi
released=$(build "$checkout" "$release")
images=("$repository:$current" "$repository:$next" "$repository:$released")

inside=()
if [ -n "${CONTEXT:-}" ]; then
  for image in "${images[@]}"; do $LOAD "$image"; done
else
  [ ! -e build/kubernetes/state ] || fail "A sandbox exists. Delete it with: $sandbox stop"
  trap '"$sandbox" stop; rm -rf "$work"' EXIT
  "$sandbox" start
  docker save --output "$work/images.tar" "${images[@]}"
  "$sandbox" import "$work/images.tar"
  inside=("$sandbox" run)
fi
"${inside[@]}" env "TEST_KUBERNETES_CONTEXT=${CONTEXT:-sandbox}" "TEST_KUBERNETES_IMAGES=${images[*]}" \
  .venv/bin/python -m pytest --no-empty-run --verbose --verbose --capture no tests/kubernetes "$@"
