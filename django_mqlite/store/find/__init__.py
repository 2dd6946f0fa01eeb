"""List and peek at messages without changing them."""
