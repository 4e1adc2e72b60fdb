"""The "encrypt" layer, which encrypts a store's values at rest."""
