"""Handles the managers' requests for the output of services. Needs no other feature."""

from strongroom.agent.features.service_logs.logs import ServiceLogs

__all__ = ["ServiceLogs"]
