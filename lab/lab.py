"""A script that runs `strongroom lab` from this source checkout: `python lab/lab.py ...`."""

import sys
from pathlib import Path

if __name__ == "__main__":
    # Replace this directory, whose modules would shadow others of the same name.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

    from strongroom.cluster.cli.main import main

    sys.argv.insert(1, "lab")
    sys.exit(main())
