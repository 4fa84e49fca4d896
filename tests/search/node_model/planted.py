"""Deliberate bugs in the agent's handling of secret files and sockets.

`make node-model-planted` inserts each bug, and checks that random sequences of test steps detect
it. The failing sequence is then replayed without the bug, and must pass.
"""

import re
import subprocess
import sys
from typing import Final

from tests.harness.security.planted import ROOT
from tests.search.node_model.regressions import STORIES
from tests.search.stories.planted import Bug, Search

_COPIES: Final = "agent/features/volume_plugin/copies.py"
_ERASING: Final = "agent/mounts/erasing.py"
_REMOVAL: Final = "agent/mounts/removal.py"
_TABLE: Final = "agent/mounts/table.py"


def _build_bug(kind: str, file: str, old: str, new: str) -> Bug:
    return Bug(kind, ((file, old, new),))


BUGS: Final = {
    "socket-serves-lapsed-file-by-name": _build_bug(
        "socket-serves-lapsed",
        "agent/workload/local_api.py",
        "            if self.may_serve(file):\n",
        "            if file.target != name:\n",
    ),
    # The faults of release 0.6.0.
    "named-owner-admits-everybody": _build_bug(
        "outsider-reads",
        "agent/mounts/access.py",
        "entries[acl.GROUP, gid] = _ENTER",
        "entries[acl.OTHERS, acl.NO_ID] = _ENTER",
    ),
    "detached-file-stays-in-old-set": _build_bug(
        "detached-in-old-set",
        _REMOVAL,
        "generations.erase(name, gone)",
        "generations.erase(name, ())",
    ),
    "failed-update-detaches-nothing": _build_bug(
        "detached-in-place",
        _TABLE,
        "detached.select_remaining(entry.service, wanted)",
        "entry.service",
    ),
    "lease-covers-only-assigned-files": _build_bug(
        "lease-cancelled",
        "agent/session/detached.py",
        "or _choose_lease(file, newer.files)",
        "or replace(file, wipe_on_lease_loss=False)",
    ),
    "open-waits-for-program": _build_bug(
        "agent-blocks", _ERASING, "flags | os.O_NONBLOCK", "flags"
    ),
    # Mistakes that their repair invites.
    "busy-file-is-never-emptied": _build_bug(
        "descriptor-not-emptied", _ERASING, "self.busy.append(os.dup(file))", "pass"
    ),
    "full-mount-loses-unrelated-files": _build_bug(
        "file-missing", _REMOVAL, "reduce_in_place(file_set.carried,", "reduce_in_place((),"
    ),
    "detaching-erases-whole-old-sets": _build_bug(
        "minute-cut-short",
        _REMOVAL,
        "generations.erase(name, gone)",
        "generations.erase(name, held if gone else ())",
    ),
    "key-stays-after-certificate-is-off": _build_bug(
        "detached-in-old-set",
        "agent/session/detached.py",
        "earlier.certificate > newer.certificate or any(",
        "any(",
    ),
    "lapse-sets-no-marker": _build_bug(
        "marker-missing", _TABLE, "complete: bool = False", "complete: bool = True"
    ),
    "update-keeps-marker": _build_bug(
        "marker-stays",
        _TABLE,
        "complete=service_id not in self._lapsed",
        "complete=service_id not in self._entries or mount.is_complete",
    ),
}
_RARE_BUGS: Final = {
    "renewal-clears-marker": _build_bug(
        "marker-missing", "agent/mounts/file_sets.py", "complete=mount.is_complete", "complete=True"
    ),
    "failed-update-keeps-certificate": _build_bug(
        "detached-in-place", "agent/session/detached.py", " and wire.KEY_TARGET in targets", ""
    ),
    "failed-volume-keeps-swapped-secret": _build_bug(
        "lease-cancelled", _COPIES, " | (held & others)", ""
    ),
    "failed-volume-keeps-removed-service": _build_bug(
        "removed-readable", _COPIES, "    return held\n", "    pass\n"
    ),
    "volume-outlasts-its-mount": _build_bug(
        "lapsed-readable",
        "agent/features/volume_plugin/volumes.py",
        "has_lost or self._has_lost_swapped(service.service_id)",
        "has_lost",
    ),
    "volume-loses-old-sets": _build_bug(
        "minute-cut-short",
        _COPIES,
        "self._find_lost(name, service, swapped)",
        "generations.held(name)",
    ),
    "repaired-service-waits": _build_bug(
        "file-missing", "agent/session/session.py", "self._holdings.resume_changed(desired)", "pass"
    ),
    "oldest-lease-counts": _build_bug(
        "minute-cut-short",
        _REMOVAL,
        "(file, name) for file in files}",
        "(file, name) for file in files} | remaining",
    ),
    "lease-of-erased-file-counts": _build_bug(
        "minute-cut-short", _TABLE, ".items() if name in present}", ".items()}"
    ),
    "busy-file-changes-owner": _build_bug(
        "descriptor-not-emptied",
        _ERASING,
        "self.busy.append(os.dup(file))",
        "self.busy.append(os.dup(file)); os.chown(name, 0, -1, dir_fd=directory)",
    ),
}
"""The bugs that a random search rarely reaches; the steps in `regressions` must find them."""
BUGS.update(_RARE_BUGS)


class _NodeSearch(Search):
    def _search(self, name: str) -> tuple[bool, str]:
        kind = self.bugs[name].kind
        command = [sys.executable, "-m", self.module, "--seed", "1", "--shrink", "0", *self.limits]
        command += ["--plant", name, "--until", kind]
        command += ["--replay", *STORIES] if name in _RARE_BUGS else []
        done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
        if (steps := re.search(r"--replay '(.*)'", done.stdout)) is None:
            return False, f"no story showed {kind}"
        if self._play("--replay", steps[1]) != 0:
            return False, "the steps fail without the bug too"
        played = re.search("played (.*)", done.stdout)
        return True, f"{kind} after {played[1] if played else 'recorded steps'}; passes without it"


if __name__ == "__main__":
    sys.exit(_NodeSearch("tests.search.node_model", BUGS, ("--stories", "200")).run(sys.argv[1:]))
