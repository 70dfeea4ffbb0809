name: Prepare the runner
description: Installs the project and the programs without which tests would be skipped, and fails if one is missing.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version-file: .python-version
        cache: pip
        cache-dependency-path: release/requirements/*.txt

    # The clients in other languages need later versions than the runner's defaults.
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-go@v7
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v7
      with:
        node-version: "26"

    # The tests run as root, but pip uses its cache only for the user who owns it.
    - name: Install the locked packages
      shell: bash
      run: make .venv/.installed-dev

    # The tests start their own servers, so the services of these packages are stopped.
    - name: Install Prometheus and Redis, and fetch the base image
      shell: bash
      run: |
        sudo apt-get update
        sudo apt-get install --yes --no-install-recommends prometheus redis-server fonts-dejavu-core
        sudo systemctl stop prometheus redis-server
        docker pull python:3.14-slim

    - name: Check that no test lacks a program or a permission
      shell: bash
      run: |
        for program in chromium prometheus promtool kubectl redis-server redis-cli ip node npm go mvn javac; do
          command -v "$program" || { echo "::error::$program is missing, so its tests would be skipped."; exit 1; }
        done
        sudo docker compose version
        sudo ip netns add probe
        sudo ip netns delete probe
        sudo unshare --user --map-root-user --pid --fork --mount-proc true
        # git would reject the checkout, because root does not own it.
        sudo git config --system --add safe.directory '*'
