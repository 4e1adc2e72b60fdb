"""Members apply every entry alike, whatever software each of them runs."""
