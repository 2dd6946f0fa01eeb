"""Read a server's reply: its enhanced status code (RFC 3463), or else its words.

Many servers report a used-up quota with a bare 550 or HTTP 400, so the codes alone would lose mail.
"""

import re

MAX_REPLY = 2_000

NAME = re.compile(
    r"""
      (?:"[^"]{0,64}" | [^\s"@]{0,256}) @ [^\s"']*       # an address
    | \b\w+ :\\?/\\?/ [^\s"]*                            # a URL, whose slashes JSON may escape
    | < [^\s<>]* >
    | (?P<kept>
        \b(?:\d{3}-)? [45]\.\d{1,3}\.\d{1,3} (?![\w-]|\.\w)
      | STOREDRV\.\w+\.Exception:[\w.]+                  # an error of Exchange
    )
    | (?<![\w\\-]) [\w\\-]+ (?:\.[\w\\-]+)+ (?::\d+)? (?:[/?\#][^\s"]*)?  # a host, with any path
    """,
    re.VERBOSE,
)
ESCAPED_SPACE = re.compile(r"\\[nrt]")
STATUS = re.compile(r"\b[45]\.\d+\.\d+\b")

MAIL_STATUSES = {"5.1.1", "5.1.2", "5.1.3", "5.1.6", "5.1.7", "5.1.10", "5.2.1", "5.2.3", "5.3.4"}
"""A bad address, a disabled mailbox, or a mail that is too large."""
ACCOUNT_STATUSES = {"5.1.8", "5.1.90", "5.2.252", "5.4.5", "5.7.8", "5.7.9", "5.7.26"}
"""A blocked sender, a used-up quota, or missing authentication."""

# These common faults are recognized at the first mail. refusals.py finds all others by repetition.
ACCOUNT_FAULT = re.compile(
    r"quota(?!tion)|credits|throttl|rate.?limit|(?<!\bde)(?!(?-i:Limited))limit"  # not a company
    r"|too many (?!recip)|unusual sending|suspen|paused|authenticat|api.?(key|token)"
    r"|to relay|relay(ing)? (access|den|not)|not verified|SendAsDenied|magnificent api"
    r"|sender (address rejected|signature|identity)",
    re.IGNORECASE,
)
MAIL_FAULT = re.compile(r"\bsize\b|too (big|large|long)|recipient count", re.IGNORECASE)
UNKNOWN_ADDRESS = re.compile(
    r"unroute?able address|(unknown|no such) user|user unknown", re.IGNORECASE
)
"""The words of servers that send no enhanced status code, such as Exim."""
PLAIN_WORD = re.compile(r"(?<![\w.-])[A-Z]?[a-z]+(?![\w-]|\.\w)")
"""A word that is not part of an id, which differs from mail to mail."""
FULL_MAILBOX = re.compile(r"\b[45]\.2\.2\b|mailbox.*(full(?!y)|quota)|over.?quota", re.IGNORECASE)
ABOUT_MAILBOX = re.compile(r"\b[45]\.2\.1\b|mailbox|inbox|\buser (is|has|account)", re.IGNORECASE)
GREYLISTED = re.compile(r"gr[ae]y.?list", re.IGNORECASE)
BAD_RECIPIENT = re.compile(
    r"\b4\.(1\.[123]|2\.1)\b|mailbox (is )?(unavailable|not found|disabled)|domain not found"
    r"|(bad|inactive|invalid|no such|unknown) (mailbox|recipient)|marked as inactive"
    r"|(mailbox|recipient|user) (not found|does not exist)"
    r"|need fully-qualified address|illegal address"
    r"|(?<!-)\bto\W* (parameter|address)",
    re.IGNORECASE,
)
ABOUT_SENDER = re.compile(
    r"\b[45]\.1\.[78]\b|sender|\bfrom\W* (address|parameter)"
    r"|\b5\.7\.\d|helo|client host",
    re.IGNORECASE,
)
MANDRILL_ACCOUNT = re.compile(r'"reject_reason":\s*"(unsigned|invalid-sender|test-mode-limit)"')
"""The faults of the account that Mandrill reports as a rejected recipient."""


def without_names(reply: bytes | str) -> str:
    """Return the reply without its addresses, hosts and URLs, which may contain any word."""
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
    return NAME.sub(r"\g<kept>", ESCAPED_SPACE.sub(" ", text[:MAX_REPLY]))


def blames_mail(text: str) -> bool:
    """Return whether a reply without names blames the mail or its recipient."""
    statuses = set(STATUS.findall(text))
    if statuses & ACCOUNT_STATUSES:
        return False
    return bool(statuses & MAIL_STATUSES or MAIL_FAULT.search(text))


def blames_account(text: str) -> bool:
    """Return whether a reply without names blames the sender's account."""
    if ACCOUNT_STATUSES.intersection(STATUS.findall(text)):
        return True
    return bool(ACCOUNT_FAULT.search(text)) and not blames_mail(text)


def blames_input(text: str) -> bool:
    """Return whether a reply without names clearly blames the recipient, or the mail's size."""
    if GREYLISTED.search(text):
        return True
    if ABOUT_SENDER.search(text) or blames_account(text):
        return False
    return blames_mail(text) or bool(UNKNOWN_ADDRESS.search(text) or BAD_RECIPIENT.search(text))


def wording_of(text: str) -> str:
    """Return the words by which to compare a refusal with others, or "" if it is final."""
    if blames_mail(text) or UNKNOWN_ADDRESS.search(text):
        return ""
    return " ".join(PLAIN_WORD.findall(text)) or "no words"
