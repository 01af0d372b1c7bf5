# Each suite of `make test-all`, in a job of its own. This workflow has not been run on GitHub yet.
name: Scheduled suites

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: |
          suites=$(python3 tests/run_suites.py --list)
          echo "suites=$suites" >> "$GITHUB_OUTPUT"

  suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    uses: ./.github/workflows/debian.yml
    with:
      command: make test-all ONLY=${{ matrix.suite }}
      timeout-minutes: 360
