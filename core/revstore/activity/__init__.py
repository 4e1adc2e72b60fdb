"""The public names of sampled load; see ``reports``."""
