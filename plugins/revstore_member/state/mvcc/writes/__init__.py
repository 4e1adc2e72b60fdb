"""Write transactions, the overlay that holds them, and its flush."""
