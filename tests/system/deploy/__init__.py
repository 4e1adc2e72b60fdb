"""The Helm chart and the other deployment examples."""
