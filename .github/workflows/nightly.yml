# Runs the tests that are too slow for every change.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: echo "names=$(python3 -m tests.nightly --list)" >> "$GITHUB_OUTPUT"

  test:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # Some tests run earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - name: Install or check the programs without which nightly tests would be skipped
        run: |
          sudo apt-get install --yes --no-install-recommends nginx-light haproxy php-cli php-predis \
            php-illuminate-redis ruby-sidekiq spin nftables
          sudo systemctl stop nginx haproxy
          sudo gem install redis-client
          sudo env "PATH=$PATH" pwsh -Version
      # The runner has cgroup v2, on which the tests cannot start their own Kubernetes.
      - if: startsWith(matrix.part, 'kubernetes')
        run: sudo env "PATH=$PATH" kind create cluster --name test
      # Network namespaces and mounts need root. The runner has Miniconda in the folder $CONDA.
      - run: |
          sudo env "PATH=$PATH" "JAVA_HOME=$JAVA_HOME" "MAMBA=$CONDA/bin/conda" CONTEXT=kind-test \
            "LOAD=kind load docker-image --name test" make test-nightly "PART=$PART"
        env:
          PART: ${{ matrix.part }}

  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 80
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # Partitions need root.
      - run: sudo env "PATH=$PATH" make soak
