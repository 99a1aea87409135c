# Runs .ci/run and all parts of the system tests in parallel, for every change, and builds the manual's site. It
# publishes the site of the main branch on GitHub Pages. For a tag vVERSION, it pushes the images and the chart of
# `make dist` to the owner's container registry, and attaches all its files to a release.
# `python -m tests.workflow` runs the jobs `test` and `release` on your machine, without their actions.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash # in a container, the default is sh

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
    container: # the system tests need root on Debian 12, namespaces, loop devices and the root control group
      image: debian:12
      options: --privileged --init --cgroupns=host --volume /dev:/dev --shm-size=8g # some tests use it as a second disk
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make python3
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the upgrade tests check out earlier releases
          persist-credentials: false
      - run: git config --system --add safe.directory "$PWD" && ${{ matrix.command }}
      - if: always()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: make docs
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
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
        uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0

  release:
    if: github.ref_type == 'tag'
    needs: [test, docs]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      REGISTRY: ghcr.io
    container: # the packages must not need a newer C library than Debian 12's; podman cannot store images on overlayfs
      image: debian:12
      options: --privileged --init --cgroupns=host --volume /var/lib/containers
    steps:
      - run: >-
          apt-get update && apt-get install --yes --no-install-recommends
          ca-certificates gh git make podman python3 qemu-user-static runc
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" pyproject.toml
      - name: Emulate arm64
        run: |
          mount --types binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
          cd /proc/sys/fs/binfmt_misc
          [ -e qemu-aarch64 ] || cat /usr/lib/binfmt.d/qemu-aarch64.conf >register
      - run: make dist IMAGE_OPTIONS='--also=arm64 --network=host'
      - name: Push the images and the chart
        run: |
          helm=$(.venv/bin/python -m tests.support.helm)
          podman login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY" <<<"$TOKEN"
          "$helm" registry login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY" <<<"$TOKEN"
          .venv/bin/python -m deploy.publish --helm "$helm" "$REGISTRY/$GITHUB_REPOSITORY_OWNER"
        env:
          TOKEN: ${{ github.token }}
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." build/dist/*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
