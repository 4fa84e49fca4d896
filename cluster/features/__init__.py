"""What only offers something. A reader can skip each folder here, and a packager can delete it.

Only `cluster.manager.features` and `cluster.cli.features` name a feature. What refuses something
is in the core, and is always on.
"""
