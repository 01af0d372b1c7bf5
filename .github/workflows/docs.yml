# Publishes the documentation site. In the repository's settings, set the source of Pages to "GitHub Actions".
# This workflow has not been run on GitHub yet.
name: Documentation

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: pages

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      # Not `make docs-site`, which first prepares the machine as a node.
      - run: |
          python deploy/package/locked.py '[docs]' > "$RUNNER_TEMP/docs.lock"
          python -m pip install --no-deps -r "$RUNNER_TEMP/docs.lock"
          python docs/build_site.py
      - uses: actions/upload-pages-artifact@v5
        with:
          path: build/site/html

  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v5
