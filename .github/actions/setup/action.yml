name: Set up
description: Install Python and the programs that the tests need.

runs:
  using: composite
  steps:
    - uses: actions/setup-python@v7
      with:
        python-version-file: .python-version
    - run: sudo .ci/run --install && echo /usr/sbin >> "$GITHUB_PATH"
      shell: bash
    # Without namespaces, the tests of PID 1 and of mounts are skipped, and those of agents fail.
    - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
