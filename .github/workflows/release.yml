# Builds a release for each tag, and attaches it to a draft release on GitHub. docs/contributing/releasing.md names the
# variables and the secret. This workflow has not been run on GitHub yet.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    environment: release
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Build and sign
        env:
          RELEASE_URL: ${{ vars.RELEASE_URL }}
          SIGNING_KEY: ${{ vars.SIGNING_KEY }}
          UPSTREAM_RESTIC: "yes"
          SECRET_KEY: ${{ secrets.SECRET_KEY }}
        run: |
          printenv SECRET_KEY | gpg --batch --import
          unset SECRET_KEY
          make release
          # A release on GitHub has no folders, so what RELEASE_URL must serve is attached as one archive too.
          mv dist/* dist/files
          tar -cf dist/repository.tar -C dist/files .
          rm -r dist/files/dists
          mv dist/repository.tar dist/files/
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: dist/files

  draft:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
