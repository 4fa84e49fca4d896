"""Optional features of the manager and the `strongroom` command.

Each feature is one folder, which can be deleted. The core refers to features only in
`cluster/manager/features.py` and `cluster/cli/shared/features.py`.
"""
