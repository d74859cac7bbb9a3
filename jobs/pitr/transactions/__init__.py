"""Finding transactions: large ones are recorded during streaming, and others are searched for in the WAL."""

from jobs.pitr.transactions.search import find_transaction
from jobs.pitr.transactions.summary import Transaction, TransactionId

__all__ = ["Transaction", "TransactionId", "find_transaction"]
