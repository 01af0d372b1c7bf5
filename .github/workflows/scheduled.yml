# The suites that take too long for every change. This workflow has not been run on GitHub yet.
name: Scheduled suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    strategy:
      fail-fast: false
      matrix:
        target: [test-clients, test-e2e-all, test-lifecycle, test-migration-trixie, test-platforms, test-soak, test-thorough]
    uses: ./.github/workflows/debian.yml
    with:
      command: make ${{ matrix.target }}
      timeout-minutes: 360
