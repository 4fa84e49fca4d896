"""The fixed list of the manager's optional features.

No other module of the manager's core refers to a specific feature. To delete a feature, remove its
folder and every line in this module that mentions the feature.
"""

from typing import Final

from strongroom.cluster.features.audit_reports import manager as audit_reports
from strongroom.cluster.features.backup_schedule import manager as backup_schedule
from strongroom.cluster.features.docker_api import manager as docker_api
from strongroom.cluster.features.doctor import manager as doctor
from strongroom.cluster.features.events import manager as events
from strongroom.cluster.features.hook_programs import manager as hook_programs
from strongroom.cluster.features.imports import manager as imports
from strongroom.cluster.features.metrics import manager as metrics
from strongroom.cluster.features.secret_access import manager as secret_access
from strongroom.cluster.features.service_logs import manager as service_logs
from strongroom.cluster.features.sign_on import manager as sign_on
from strongroom.cluster.features.store_migration import manager as store_migration
from strongroom.cluster.features.ui import manager as ui
from strongroom.cluster.features.vault_api import manager as vault_api
from strongroom.cluster.manager.feature_interfaces import Features

FEATURES: Final = Features(
    routes=[
        audit_reports.ROUTES,
        docker_api.ROUTES,
        events.ROUTES,
        hook_programs.ROUTES,
        imports.ROUTES,
        secret_access.ROUTES,
        service_logs.ROUTES,
        sign_on.ROUTES,
        ui.ROUTES,
        vault_api.ROUTES,
    ],
    admin_routes=[
        audit_reports.create_admin_routes,
        doctor.create_routes,
    ],
    duties={"directory": sign_on.check_directory},
    findings=sign_on.FINDINGS,
    monitor=metrics.PrometheusMonitor,
    read_database_hook=hook_programs.read_database_hook,
    run_backup_schedule=backup_schedule.run,
    migrate_store=store_migration.migrate,
)
