"""Operations on the database as a whole, rather than on the messages of a queue."""
