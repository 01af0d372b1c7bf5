# The release check, and each suite of `make test-nightly` in a job of its own.
# This workflow has not been run on GitHub yet.
name: Scheduled suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# The simulators run consecutive seeds, so the seeds of two nights are 10,000 apart.
jobs:
  release-check:
    uses: ./.github/workflows/debian.yml
    with:
      name: release-check
      command: make release-check SEED=${{ github.run_number }}0000
      timeout-minutes: 300

  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: |
          suites=$(python3 tests/run_suites.py nightly --list --skip 'bench-*')
          echo "suites=$suites" >> "$GITHUB_OUTPUT"

  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    uses: ./.github/workflows/debian.yml
    with:
      name: ${{ matrix.suite }}
      command: make test-nightly ONLY=${{ matrix.suite }} SEED=${{ github.run_number }}0000
      timeout-minutes: 360

  benchmarks:
    uses: ./.github/workflows/debian.yml
    with:
      name: benchmarks
      command: make test-nightly ONLY='bench-*'
      timeout-minutes: 360
