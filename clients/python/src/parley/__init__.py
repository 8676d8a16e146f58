"""The asyncio client for Parley. Start with connect(), or use parley.blocking in a program without asyncio.

A failed call raises a subclass of Error. A timeout raises parley.TimeoutError, which "from parley import *" does not import.
"""

from . import _errors, blocking
from ._changes import Change
from ._client import Client, connect
from ._errors import (
    HANDLER_FAILED, NOT_DELIVERED, UNKNOWN,
    AgentError, Error, HandlerError, JobCancelledError, JobFailedError, NoReceiverError, NoResultError, NotFoundError, PartialError,
    Published, RefusedError, TooLargeError, UsageError,
)
from ._handling import Never, NotNow
from ._jobs import Job, JobStatus, StoredJob
from ._listener import Listener
from ._maps import Hold, Map, Watch
from ._members import Member
from ._messages import Message, Receipt, Reply, Stored
from ._query import NodeResult
from ._subscription import Subscription

__version__ = "0.6.0-dev"

TimeoutError = _errors.TimeoutError  # not in __all__, where "import *" would hide the built-in class

__all__ = [
    "HANDLER_FAILED", "NOT_DELIVERED", "UNKNOWN",
    "AgentError", "Error", "HandlerError", "JobCancelledError", "JobFailedError", "NoReceiverError", "NoResultError", "NotFoundError",
    "PartialError", "RefusedError", "TooLargeError", "UsageError",
    "Change", "Client", "Hold", "Job", "JobStatus", "Listener", "Map", "Member", "Message", "Never", "NodeResult", "NotNow", "Published",
    "Receipt", "Reply", "Stored", "StoredJob", "Subscription", "Watch",
    "blocking", "connect",
]
