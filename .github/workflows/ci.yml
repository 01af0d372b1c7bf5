# This workflow has not been run on GitHub yet.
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
    uses: ./.github/workflows/debian.yml
    with:
      name: ci
      command: .ci/run
      timeout-minutes: 90
