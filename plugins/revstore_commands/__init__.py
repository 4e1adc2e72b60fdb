"""The commands of ``revstore``, and the renderers that they show values with."""
