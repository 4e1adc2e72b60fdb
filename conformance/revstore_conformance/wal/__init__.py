"""Write-ahead log checks."""
