"""Imports the product's modules into the fork server of `preloaded.py`."""

import gc
from importlib import import_module

from strongroom.cluster.cli.main import COMMANDS, command_module
from tests.harness.clusters.preloaded import MODULES

for name in MODULES:
    import_module(name)
for name in COMMANDS:
    command_module(name)

gc.collect()
gc.freeze()
