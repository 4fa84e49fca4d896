"""Random sequences of operator actions on a real cluster, checked against a model."""
