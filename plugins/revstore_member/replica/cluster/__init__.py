"""The member among its peers: who leads, who belongs, and whose data is corrupt."""
