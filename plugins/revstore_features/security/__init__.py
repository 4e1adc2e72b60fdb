"""The security log: changes of access, operations, failed logins and refused calls."""
