# All nodes use this image. Environment variables configure each container.
#
# The base image is an argument, for hosts that cannot pull the default image. It must be Debian or similar, and have
# Python 3.14 or 3.15 with venv:
#     docker build -f docker/Dockerfile --build-arg MUFAKAT_BASE_IMAGE=my-debian -t mufakat:local .
ARG MUFAKAT_BASE_IMAGE=python:3.14-slim

# Build stage. Only /opt/mufakat is copied to the final image, without pip, its configuration or the sources.
FROM ${MUFAKAT_BASE_IMAGE} AS build

ENV PIP_CONFIG_FILE=/src/docker/wheels/pip.conf PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 \
    PIP_ROOT_USER_ACTION=ignore

RUN python3 -m venv /opt/mufakat

# The dependencies change less often than our code, so they have their own layer. Their hashes are locked. They
# include the build tools for our packages, so the second step downloads nothing. If the build cannot reach PyPI,
# `make base-image` puts the wheels into docker/wheels.
COPY docker/wheels /src/docker/wheels/
COPY release/requirements/run.txt /src/release/requirements/
RUN /opt/mufakat/bin/pip install --only-binary :all: --require-hashes --requirement /src/release/requirements/run.txt

# A node needs neither the build tools nor the C and Cython sources in the wheels. It uses only lupa's Lua 5.1.
COPY . /src/
RUN /opt/mufakat/bin/pip install --no-index --no-deps --no-build-isolation /src \
    && /opt/mufakat/bin/pip uninstall --quiet --yes \
        editables hatchling packaging pathspec pluggy tomlkit trove-classifiers pip \
    && find /opt/mufakat -type f \( -name '*.[ch]' -o -name '*.pyx' -o -name '*.px[di]' \
        -o -path '*/lupa/lua*.so' ! -name 'lua51.*' \) -delete


FROM ${MUFAKAT_BASE_IMAGE}

RUN useradd --system --uid 10001 --user-group --no-create-home --shell /usr/sbin/nologin mufakat \
    && install --directory --owner mufakat --group mufakat --mode 0700 /var/lib/mufakat /var/lib/mufakat-shared

# python:3.14-slim has no bytecode, and the user cannot write any. Each command would compile the standard library.
RUN python3 -m compileall -q -x '/(site-packages|dist-packages|test|idlelib|tkinter|turtledemo)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"

COPY --from=build /opt/mufakat /opt/mufakat

USER mufakat
WORKDIR /var/lib/mufakat
VOLUME /var/lib/mufakat
ENV PATH=/opt/mufakat/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    MUFAKAT_DATA_DIR=/var/lib/mufakat \
    MUFAKAT_LISTEN_HOST=0.0.0.0 \
    MUFAKAT_CLIENT_PORT=8000

# Checks only that the event loop responds. Restarting one node would not fix a missing leader.
# The check shares the container's CPU limit with the node, so it avoids the slow import of `http.client`.
# The start period ends with the first success. It is long, because a node reads its data before it listens.
HEALTHCHECK --interval=10s --timeout=15s --start-period=10m --retries=3 \
    CMD ["python3", "-I", "-S", "-c", "import os, socket, sys; s = socket.create_connection((os.environ['MUFAKAT_LISTEN_HOST'], os.environ['MUFAKAT_CLIENT_PORT']), 10); s.sendall(b'GET /livez HTTP/1.0\\r\\nHost: localhost\\r\\n\\r\\n'); sys.exit(s.makefile('rb').read().split()[1:2] != [b'200'])"]

STOPSIGNAL SIGTERM
CMD ["mufakat", "serve"]

# These lines are last, so that a new revision rebuilds no layer. The build has no git, so pass the version:
#     docker build --build-arg MUFAKAT_VERSION=$(python3 clients/python/mufakat_cli/version.py) ...
ARG MUFAKAT_VERSION=
ENV MUFAKAT_VERSION=${MUFAKAT_VERSION}
ARG MUFAKAT_REVISION=unknown
ARG MUFAKAT_SOURCE=unknown
LABEL org.opencontainers.image.title="Mufakat" \
    org.opencontainers.image.description="A lock manager, an at-least-once queue and a MESI-coherent cache over HTTP/JSON, replicated by Raft" \
    org.opencontainers.image.version="${MUFAKAT_VERSION:-unknown}" \
    org.opencontainers.image.revision="${MUFAKAT_REVISION}" \
    org.opencontainers.image.source="${MUFAKAT_SOURCE}" \
    org.opencontainers.image.licenses="Apache-2.0"
