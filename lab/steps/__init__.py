"""The steps of the tour and of the scenarios."""
