"""Programs that attack a running lab, or search its files and traffic for secret values.

Run them with `python -m strongroom.lab.probes.NAME`.
"""
