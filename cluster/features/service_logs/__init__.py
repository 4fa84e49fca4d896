"""`strongroom service logs`: the recent output of a service. It needs no other feature."""
