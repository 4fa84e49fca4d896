"""The fewest settings with which a manager starts."""

MINIMAL_SETTINGS: dict[str, str | None] = {"name": "m1", "advertise": "10.0.0.1"}
