"""The guided lab: a tour, scenarios and tasks on a real cluster on this machine."""
