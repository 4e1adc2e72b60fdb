"""An optional log of who changed which key, when and from where."""
