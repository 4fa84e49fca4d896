"""The web page of `strongroom dev`:  python -m strongroom.cluster.features.dev.page

Loads the page's modules while the manager starts, and runs `strongroom ui --edit` when standard
input ends, which means that the context exists.
"""

import sys
from importlib import import_module

from strongroom.cluster.cli.main import main

if __name__ == "__main__":
    import_module("strongroom.cluster.features.ui.server")
    sys.stdin.read()
    # In a container the environment may name a port, which another dev cluster has taken.
    command = ["ui", "--edit", "--quiet"]
    sys.exit(main(command) and main([*command, "--port", "0"]))
