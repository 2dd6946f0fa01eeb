name: Set up
description: Install the versions of Python and the programs that the tests need.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version: | # the last one is the default
          3.15
          3.13
          3.12
          3.11
    - run: sudo .ci/run --install && echo /usr/sbin >> "$GITHUB_PATH"
      shell: bash
    # Without namespaces, the tests of PID 1 and of mounts are skipped, and those of agents fail.
    - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
