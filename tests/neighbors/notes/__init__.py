"""An app with generic relations, whose tasks report the tenant that they see."""
