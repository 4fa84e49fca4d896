"""The fewest settings with which a manager starts."""

LEAST: dict[str, str | None] = {"name": "m1", "advertise": "10.0.0.1"}
