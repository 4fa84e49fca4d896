"""Projects: limits for all objects that have a label."""

from collections.abc import Mapping
from typing import NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import UNSET, Body, Unset, Written, operation


class ProjectLimits(Body):
    """Limits to set; null for no limit. `max_secrets` counts secrets and configs."""

    max_secrets: int | Unset | None = UNSET
    max_bytes: int | Unset | None = UNSET
    max_services: int | Unset | None = UNSET
    closed: bool | None = None
    """Whether deployers scoped to other labels are forbidden to add the project's label.

    Null leaves the setting unchanged.
    """


class ProjectDraft(ProjectLimits):
    """A new project, with its one label."""

    name: str
    label: Mapping[str, str]


class ProjectName(Written):
    """The project that was created or removed."""

    name: str


class Project(Written):
    """A project with its current usage and its limits; null is no limit."""

    name: str
    label: str
    secrets: int
    bytes: int
    services: int
    max_secrets: int | None
    max_bytes: int | None
    max_services: int | None
    closed: NotRequired[bool]
    created_at: str | None


class ProjectList(TypedDict):
    """Projects, by name."""

    projects: list[Project]


@operation("POST", "/v1/projects", status=201)
def create_project(*, body: ProjectDraft) -> ProjectName:
    """Create a project: limits for the objects that have a label."""


@operation("GET", "/v1/projects")
def list_projects() -> ProjectList:
    """List the projects whose label the caller may view, with their usage."""


@operation("PATCH", "/v1/projects/{name}")
def update_project(name: str, *, body: ProjectLimits) -> Project:
    """Change a project's limits, or close or open it."""


@operation("DELETE", "/v1/projects/{name}")
def remove_project(name: str) -> ProjectName:
    """Remove a project; the objects that have its label stay."""
