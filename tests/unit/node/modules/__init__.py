"""The bundled modules."""
