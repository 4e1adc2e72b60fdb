"""The security log: changes to users and roles, failed logins and refused calls."""
