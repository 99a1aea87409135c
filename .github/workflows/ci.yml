# Runs .ci/run and all parts of the system tests in parallel, for every change, and builds the manual's site. It
# publishes the site of the main branch on GitHub Pages. For a tag vVERSION, it pushes the images and the chart of
# `make dist` to the owner's container registry, and attaches all its files to a release.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run
          - make test-system PART=1/6
          - make test-system PART=2/6
          - make test-system PART=3/6
          - make test-system PART=4/6
          - make test-system PART=5/6
          - make test-system PART=6/6
    env:
      SKIPS_FAIL: "1"
    container: # the system tests need root on Debian 12, namespaces and loop devices
      image: debian:12
      options: --privileged --init --volume /dev:/dev
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make python3
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
          persist-credentials: false
      - run: git config --system --add safe.directory "$PWD" && ${{ matrix.command }}
      - if: always()
        uses: actions/upload-artifact@v5
        with:
          name: logs-${{ strategy.job-index }}
          path: |
            build/ci
            build/durations
            build/failures

  docs:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make docs
      - uses: actions/upload-pages-artifact@v4
        with:
          path: build/site

  pages:
    if: github.event_name == 'push' && github.ref == 'refs/heads/main'
    needs: [test, docs]
    runs-on: ubuntu-24.04
    concurrency: pages
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v4

  release:
    if: github.ref_type == 'tag'
    needs: [test, docs]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml
      - uses: docker/setup-qemu-action@v3
        with:
          platforms: arm64
      - run: sudo python3 deploy/needs.py deb deb-cross
      - run: make dist IMAGE_OPTIONS=--also=arm64
      - name: Push the images and the chart
        run: |
          helm=$(.venv/bin/python -m tests.support.helm)
          podman login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$TOKEN"
          "$helm" registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$TOKEN"
          .venv/bin/python -m deploy.publish --helm "$helm" "ghcr.io/$GITHUB_REPOSITORY_OWNER"
        env:
          TOKEN: ${{ github.token }}
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." build/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
