"""The shipped renderers: JSON, gzip and Kubernetes objects."""
