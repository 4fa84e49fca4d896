"""Handles the managers' requests for the log output of services.

This optional feature does not depend on any other feature.
"""

from strongroom.agent.features.service_logs.logs import ServiceLogs

__all__ = ["ServiceLogs"]
