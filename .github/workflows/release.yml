# Builds and checks a release, and for a tag publishes it on PyPI (docs/internals/building.md).
# Started by hand, it does not publish.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  sdist:
    name: source distribution
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: deploy/release/build sdist
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
          SOURCE: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: dist-sdist
          path: dist/*.tar.gz

  # The Python versions, and how each wheel is checked, are in pyproject.toml.
  wheels:
    name: wheels on ${{ matrix.system }}
    needs: sdist
    strategy:
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.system }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist-sdist
          path: dist
      - run: pipx run cibuildwheel==4.3.5 --output-dir wheels dist/*.tar.gz
      - uses: actions/upload-artifact@043fb46d1a93c77aae656e7c1c64a875d1fc6a0a # v7.0.1
        with:
          name: dist-${{ matrix.system }}
          path: wheels/*.whl

  # These systems have no compiler.
  systems:
    name: ${{ matrix.image }} on ${{ matrix.machine }}
    needs: wheels
    strategy:
      matrix:
        image: ["debian:12", "debian:13", "ubuntu:24.04"]
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    container: ${{ matrix.image }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates python3-venv
      - run: deploy/release/build check

  image:
    name: container image
    needs: wheels
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist-ubuntu-24.04
          path: dist
      - run: docker build -f deploy/Dockerfile -t sentrio --build-arg WHEELS=dist .
      - run: docker run --rm -i --entrypoint python3 sentrio - <deploy/release/check.py

  publish:
    if: github.ref_type == 'tag'
    needs: [sdist, wheels, systems, image]
    runs-on: ubuntu-24.04
    environment:
      name: pypi
      url: https://pypi.org/p/sentrio
    permissions:
      id-token: write # for trusted publishing
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: dist-*
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@dc37677b2e1c63e2034f94d8a5b11f265b73ba33 # v1.14.2
