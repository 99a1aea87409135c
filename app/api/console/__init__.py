"""The web console, served on the admin API's port.

The console has no permissions of its own. It calls the admin API and S3 with the credentials of the signed-in user,
like any other client, so policies, rate limits and the audit log apply to it.

- `context.py`: one request of a signed-in user. Pages call the APIs only through it.
- `site.py`: routing, sessions, protection against cross-site requests, and error pages.
- `pages.py`: the table of all pages, and the menu. Each section has its own modules.
- `texts/en/`: all user-visible text. `formats.py` formats sizes, numbers and times.
- `templates/`, `static/`: HTML, style sheets and small JavaScript modules. There is no build step.

Inline styles and scripts do not work, because the Content-Security-Policy allows only files from `static/`.
"""
