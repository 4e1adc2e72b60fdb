"""Lists a member's connections for operators, and limits what one user may do."""
