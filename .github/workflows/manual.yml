# Publishes the manual on GitHub Pages. It runs on main because Pages refuses tags by default.
name: Manual

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency: manual # or an older run could overwrite a newer one

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      released: ${{ steps.changelog.outputs.released }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: changelog
        run: grep -q '^## .* - unreleased$' CHANGELOG.md || echo released=true >> "$GITHUB_OUTPUT"
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install . --group docs
      - run: python -m sphinx -W --keep-going -d build/doctrees -b html docs build/html
      - uses: actions/upload-pages-artifact@v5
        with:
          path: build/html

  deploy:
    if: needs.build.outputs.released == 'true' # the site describes the version on PyPI
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions:
      id-token: write
      pages: write
    steps:
      - id: deploy
        uses: actions/deploy-pages@v5
