"""The guided lab: a tour, scenarios and exercises that use a real cluster on this machine."""
