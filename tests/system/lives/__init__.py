"""Generated lives of a cluster: forcings, restores, copies and an unreliable archive."""
