# The commands of DEVELOPMENT.md. `make test-container` runs the first job locally in a similar setting:
# as root, without Git, with a small /dev/shm, and under a process 1 that does not reap orphans.
name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  debian:
    strategy:
      fail-fast: false
      matrix:
        release: [12, 13]
    runs-on: ubuntu-latest
    container: debian:${{ matrix.release }}
    timeout-minutes: 30
    steps:
      # The image has no Git, so this unpacks an archive of the commit.
      - uses: actions/checkout@v5
      - run: apt-get update && apt-get install -y make
      - run: make demo
      - run: make test

  # Only on Debian 12, like the merge gate, since the findings of these tools vary with their versions.
  lint:
    runs-on: ubuntu-latest
    container: debian:12
    timeout-minutes: 30
    steps:
      - run: apt-get update && apt-get install -y make ca-certificates git
      # The list of older files is compared with the history.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      # `make lint` installs lua-language-server with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # This also checks that docs/api is up to date.
      - run: make lint
      - run: make layers
