"""Makes random changes on one node, and compares what processes can read with a model.

See docs/design/node-model.md.
"""
