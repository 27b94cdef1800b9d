# The two commands of DEVELOPMENT.md. `make test-container` runs them locally in a similar setting: as
# root, without Git, with a small /dev/shm, and under a process 1 that does not reap orphans.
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
