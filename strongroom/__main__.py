"""The entry point for `python -m strongroom`, which runs the `strongroom` command."""

import sys

from strongroom.cluster.cli.main import main

sys.exit(main())
