# Runs a command as root on Debian 12: the tests install packages and create namespaces, mounts and cgroups, and some
# install programs with micromamba. GitHub hosts no Debian runner, so the job runs in a privileged container.
name: Run on Debian

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      timeout-minutes:
        type: number
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.timeout-minutes }}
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
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # The upgrade tests build earlier releases from the history.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ${{ inputs.command }}
