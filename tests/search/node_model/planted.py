"""Bugs in the node's files and sockets, for `make node-model-planted` to find.

Each must be found by random steps, which must then pass on the product without the bug.
"""

import re
import subprocess
import sys
from typing import Final

from tests.harness.planted import ROOT
from tests.search.stories.planted import Bug, Search


def _bug(kind: str, file: str, old: str, new: str) -> Bug:
    return Bug(kind, ((file, old, new),))


BUGS: Final = {
    "socket-serves-lapsed-file-by-name": _bug(
        "socket-serves-lapsed",
        "agent/workload/local_api.py",
        "            if self.may_serve(file):\n",
        "            if file.target != name:\n",
    ),
}


class _NodeSearch(Search):
    def _search(self, name: str) -> tuple[bool, str]:
        kind = self.bugs[name].kind
        command = [sys.executable, "-m", self.module, "--seed", "1", "--shrink", "0", *self.limits]
        command += ["--plant", name, "--until", kind]
        done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
        if (steps := re.search(r"--replay '(.*)'", done.stdout)) is None:
            return False, f"no story showed {kind}"
        if self._play("--replay", steps[1]) != 0:
            return False, "the steps fail without the bug too"
        return True, f"{kind} after {re.search('played (.*)', done.stdout)[1]}; passes without it"


if __name__ == "__main__":
    sys.exit(_NodeSearch("tests.search.node_model", BUGS, ("--stories", "200")).run(sys.argv[1:]))
