name: Set up
description: Prepare a privileged Debian container for the gate or a long part.

inputs:
  save-cache:
    description: Whether this job saves the cache. Only the gate does, so that the cache has all that the gate needs.
    default: "false"

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3 # for conda-forge's cosign, actionlint and Python
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - uses: actions/setup-node@v4 # for the tests' identity provider and file watchers
      with:
        node-version: 26
    # Not in /usr/local, as in the image python:3.x: the booted test machines have their own.
    - name: Install the Python of .python-version, which Debian 12 does not package
      shell: bash
      run: |
        micromamba create --yes --prefix /opt/python --override-channels --channel conda-forge "python=$(<.python-version)"
        echo /opt/python/bin >>"$GITHUB_PATH"
    - name: Let git accept the checkout, which belongs to the runner's account
      shell: bash
      run: chown -R 0:0 .
    # The runner's kernel is Ubuntu's. The job `without-root` of ci.yml tests with the restriction.
    - name: Allow user namespaces without root, as Debian does
      shell: bash
      run: echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
    - name: Name the cache after the week, because Debian roots expire after one
      id: week
      shell: bash
      run: |
        echo "STRONGROOM_TEST_CACHE=/var/cache/strongroom/roots" >>"$GITHUB_ENV"
        echo "PIP_CACHE_DIR=/var/cache/strongroom/pip" >>"$GITHUB_ENV"
        echo "name=$(date +%G-%V)" >>"$GITHUB_OUTPUT"
    - if: inputs.save-cache == 'true'
      uses: actions/cache@v4
      with:
        path: /var/cache/strongroom
        key: debian-${{ steps.week.outputs.name }}-${{ hashFiles('requirements.lock', 'tools/locks/*.lock', 'tools/*.sh') }}
        restore-keys: debian-${{ steps.week.outputs.name }}-
    - if: inputs.save-cache != 'true'
      uses: actions/cache/restore@v4
      with:
        path: /var/cache/strongroom
        key: debian-${{ steps.week.outputs.name }}-${{ hashFiles('requirements.lock', 'tools/locks/*.lock', 'tools/*.sh') }}
        restore-keys: debian-${{ steps.week.outputs.name }}-
    - shell: bash
      run: tools/install_test_packages.sh
