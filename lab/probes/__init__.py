"""Programs that attack or search a running lab: `python -m strongroom.lab.probes.NAME`."""
