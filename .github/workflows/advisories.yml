# Fails when a pinned library, or the package of the latest release, lacks a fix. See docs/internals/packaging.md.
name: Advisories

on:
  schedule:
    - cron: "17 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash # in a container, the default is sh

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    container:
      image: debian:12
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates gh git python3
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Download the bill of materials of the latest release, if there is one
        run: |
          releases=$(gh release list --exclude-drafts --limit 1)
          [ -z "$releases" ] || gh release download --pattern 'zapfs-deb-amd64-*.cdx.json' --dir build/bills
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
      - run: shopt -s nullglob && python3 -m deploy.advisories build/bills/*
