"""Summarises skipped tests: the missing prerequisites, and the command that installs them.

A reason to skip reads "no THING; advice", or starts with "needs root".
"""

import os
import re

INSTALL = "sudo tools/install_test_packages.sh && make test-tools"


def _advise_rights():
    """Return advice on how to get the right to mount. In most containers, sudo does not help."""
    how = "with sudo" if os.geteuid() else "in a container with --privileged, on Linux 6.4 or later"
    return f"tests of mounts and isolation need root's right to mount (run {how})"


def summarize_skips(reasons):
    """Return one line about the skipped tests, given the reason of each."""
    missing, others = set(), set()
    for reason in reasons:
        if reason.startswith("needs root"):
            others.add(_advise_rights())
        elif found := re.match(r"no ([^;:]+)", reason):
            missing.add(found[1])
        else:
            others.add(reason.partition("\n")[0])
    causes = sorted(others)
    if missing:
        names = ", ".join(sorted(missing, key=str.lower))
        causes.append(f"missing {names}; to install on Debian, run: {INSTALL}")
    return f"{len(reasons)} skipped: {'; '.join(causes)}"
