"""The commands for operators, teams, projects and contexts."""
