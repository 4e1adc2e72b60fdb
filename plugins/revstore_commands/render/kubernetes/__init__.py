"""Shows the values that Kubernetes stores as the YAML that kubectl prints."""
