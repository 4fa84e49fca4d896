"""Random changes on one node, judged by what real processes can read: docs/design/node-model.md."""
