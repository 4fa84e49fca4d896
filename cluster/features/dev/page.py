"""The process that serves the web page of `strongroom dev`.

Run it as `python -m strongroom.cluster.features.dev.page`. To save time, it imports the web server
while the manager is still starting. It then waits for the end of standard input, by which the
parent signals that the cluster is ready. Then it runs `strongroom ui --edit`.
"""

import sys
from importlib import import_module

from strongroom.cluster.cli.main import main
from strongroom.cluster.protocol.dumps import forbid_dumps

if __name__ == "__main__":
    forbid_dumps()
    import_module("strongroom.cluster.features.ui.server")
    sys.stdin.read()
    # In a container the environment may name a port, which another dev cluster has taken.
    command = ["ui", "--edit", "--quiet"]
    sys.exit(main(command) and main([*command, "--port", "0"]))
