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
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Check that the runner has PowerShell, without which tests/powershell would be skipped
        run: sudo env "PATH=$PATH" pwsh -Version
      # Network namespaces and mounts need root. `-rfEs` makes pytest list each skipped test with its reason.
      - run: sudo env "PATH=$PATH" PYTEST_ADDOPTS=-rfEs make test-nightly

  redis:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # The runner has Miniconda in the folder $CONDA.
      - run: make test-redis MAMBA="$CONDA/bin/conda"

  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: make soak
