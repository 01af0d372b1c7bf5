# This workflow has not been run on GitHub yet.
#
# .ci/run needs root on Debian 12, because it installs packages and creates namespaces, mounts and cgroups, and it needs
# micromamba to install Docker's clients. GitHub hosts no Debian runner, so the job runs in a privileged container.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: debian:12
      # The runtime's overlay mounts cannot be stacked on the container's own overlay, so /tmp is a volume.
      options: --privileged --init --cgroupns=host --volume /tmp
    steps:
      - name: Install build tools
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends bzip2 ca-certificates curl git make python3 python3-venv
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The upgrade tests build earlier releases from the history.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run
