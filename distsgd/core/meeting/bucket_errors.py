"""Turns obstore's errors into one line. Theirs fill a page, and quote URLs and answers that may hold credentials."""

import re

CREDENTIALS = {
    "s3": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "gs": "GOOGLE_APPLICATION_CREDENTIALS",
    "az": "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
}
REFUSALS = {  # waiting does not help with these
    "<Code>(NoSuchBucket|ContainerNotFound|InvalidBucketName)": "the bucket does not exist; create it first",
    "/latest/api/token|/latest/meta-data|/computeMetadata/|/identity/oauth2/": "there are no credentials; export {}",
    "redirect without LOCATION|<Code>(AuthorizationHeaderMalformed|IllegalLocation)": (
        "the bucket is in another region; export AWS_REGION"
    ),
    "<Code>RequestTimeTooSkewed": "this machine's clock is wrong; set it",
    "<Code>(ExpiredToken|InvalidToken)|invalid_grant": "the credentials have expired; renew them",
    "501 Not Implemented|not yet implemented": "its server lacks conditional writes; meet at tcp://HOST:PORT instead",
    "InvalidCertificate": "its server's certificate is not trusted; name the authority's file in SSL_CERT_FILE",
}
OUTAGES = {
    "ConnectionRefused": "Connection refused",
    "dns error": "its server's name is not found",
    "TimedOut|timed out": "it does not answer",
    "HTTP error": "the connection has failed",
}


def translated(error: Exception, scheme: str) -> OSError:
    text, variables = str(error), CREDENTIALS[scheme]
    if refusal := _first(REFUSALS, text):
        return PermissionError(refusal.format(variables))
    if isinstance(error, FileNotFoundError):
        return FileNotFoundError("its server answers 404 Not Found")
    if type(error).__name__ in ("AlreadyExistsError", "PreconditionError"):
        return FileExistsError("the key is taken")
    if status := re.search(r"status code: (\d{3})[A-Za-z ]{0,40}", text):
        code = re.search(r"<Code>(\w{1,60})</Code>", text)
        answer = f"its server answers {f'{status[1]} {code[1]}' if code else status[0].partition(': ')[2]}"
        if status[1] in ("401", "403"):
            return PermissionError(f"{answer}; check {variables}, which must allow to list, read, write and delete")
        return OSError(answer)
    return OSError(_first(OUTAGES, text) or re.sub(r"""\w+://\S+|["'<{].*""", "...", text.partition("\n")[0])[:160])


def _first(meanings: dict[str, str], text: str) -> str | None:
    return next((meaning for pattern, meaning in meanings.items() if re.search(pattern, text)), None)
