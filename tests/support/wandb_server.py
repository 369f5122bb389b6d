"""A small W&B server on loopback, which answers what wandb and wandb-workspaces ask, and keeps it."""

import json
import os
import re
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ENTITY = "someone"


class Server(ThreadingHTTPServer):
    request_queue_size = 128  # W&B uploads all figures at once, and a full queue resets connections


class Handler(BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0)).decode("utf-8", "replace")
        reply = {}
        self.server.is_answering.wait()
        if self.server.trouble:
            return self.fail()
        if self.path == "/graphql":
            call = json.loads(body)
            operation = re.search(r"(?:query|mutation)\s+(\w+)", call["query"])[1]
            variables = call.get("variables") or {}
            if operation == "UpsertBucket" and variables["name"] in self.server.deleted:
                message = f"run {variables['name']} was previously created and deleted; try a new run id"
                return self.reply({"errors": [{"message": message}]}, self.server.deleted_status)
            self.server.calls.append((operation, variables))
            reply = {"data": data(operation, variables, self.headers["Host"]) or of_sweeps(operation, self.server)}
            if operation == "RunResumeStatus":
                reply = {"data": of_resumed(self.server.calls, variables["name"])}
            if operation == "PresentRuns":
                reply = {"data": of_present(self.server, variables)}
        elif status := find_refusal(self.server, self.path):
            return self.reply({}, status)
        else:
            self.server.calls.append((f"{self.command} {self.path}", body))
        return self.reply(reply)

    def reply(self, reply, status=200):
        text = json.dumps(reply).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def fail(self):
        """Answer with an error status, answer nothing until the server ends, or close the connection."""
        if self.server.trouble.isdigit():
            self.send_error(int(self.server.trouble))
        elif self.server.trouble == "slow":
            self.server.is_closing.wait()

    do_GET = do_POST = do_PUT = do_CONNECT = answer

    def log_message(self, *ignored):
        """Print nothing."""


def find_refusal(server, path):
    for part, status in server.refused.items():
        if part in path:
            return status
    return None


def data(operation, variables, host):
    """What W&B returns, as far as its clients look at it."""
    if operation == "UpsertBucket":
        entity = variables.get("entity") or ENTITY
        project = {"id": "cHJvamVjdA==", "name": variables["project"], "entity": {"id": "ZW50aXR5", "name": entity}}
        run = {"id": "cnVu", "project": project} | {key: variables[key] for key in ("name", "displayName", "config")}
        return {"upsertBucket": {"bucket": run, "inserted": True}}
    if operation == "CreateRunFiles":
        files = [{"name": name, "uploadUrl": f"http://{host}/upload/{name}"} for name in variables["files"]]
        return {"createRunFiles": {"runID": variables["run"], "uploadHeaders": [], "files": files}}
    if operation == "UpsertView2":
        return {"upsertView": {"view": {"id": "dmlldw==", "name": variables["name"]}, "inserted": True}}
    if operation in ("Viewer", "GetDefaultEntity"):
        return {"viewer": {"id": "dXNlcg==", "entity": ENTITY, "username": ENTITY, "teams": {"edges": []}}}
    return {}


def list_ids(server, entity, project):
    """Return the ids of a project's runs that have not been deleted."""
    ids = set()
    for operation, asked in server.calls:
        if operation == "UpsertBucket" and (asked.get("entity") or ENTITY, asked["project"]) == (entity, project):
            ids.add(asked["name"])
    return ids - server.deleted


def count_rows(server, path):
    """Return the length of a run's history. Rows that are sent again replace those at their offset."""
    num_rows = 0
    for name, body in server.calls:
        if name.endswith(f"/{path}/file_stream"):
            chunk = json.loads(body).get("files", {}).get("wandb-history.jsonl")
            if chunk:
                num_rows = max(num_rows, chunk["offset"] + len(chunk["content"]))
    return num_rows


def of_present(server, variables):
    """Return W&B's answer to a search for runs by their ids."""
    ids = list_ids(server, variables["entity"], variables["project"])
    edges = []
    for run_id in ids.intersection(json.loads(variables["filters"])["name"]["$in"]):
        num_rows = count_rows(server, f"{variables['entity']}/{variables['project']}/{run_id}")
        edges.append({"node": {"name": run_id, "historyLineCount": num_rows}})
    return {"project": {"runs": {"edges": edges}} if ids else None}


def of_sweeps(operation, server):
    """What W&B tells an agent: one of `server.trials` at each heartbeat."""
    if operation == "CreateAgent":
        return {"createAgent": {"agent": {"id": "YWdlbnQ="}}}
    if operation == "Heartbeat":
        return {"agentHeartbeat": {"commands": json.dumps([server.trials.pop()] if server.trials else [])}}
    if operation == "SweepWithRuns":
        return {"project": {"sweep": {"config": "program: run.py", "runs": {"edges": []}}}}
    return {}


def streamed(calls, run_id, file):
    """The lines of a file of a run that came through its stream."""
    streams = [json.loads(body) for name, body in calls if name.endswith(f"/{run_id}/file_stream")]
    return [json.loads(line) for each in streams for line in each.get("files", {}).get(file, {}).get("content", ())]


def summary_on(server, run_id):
    """The summary that the server has of a run, without W&B's own keys."""
    last = streamed(server.calls, run_id, "wandb-summary.json")[-1]
    return {key: value for key, value in last.items() if not key.startswith("_")}


def of_resumed(calls, run_id):
    """What W&B tells a client that resumes a run: how far the run's stream has come."""
    rows, summaries = (streamed(calls, run_id, file) for file in ("wandb-history.jsonl", "wandb-summary.json"))
    run = {"id": "cnVu", "name": run_id, "config": "{}", "wandbConfig": '{"t": 1}', "tags": []}
    run |= {"historyLineCount": len(rows), "historyTail": json.dumps([json.dumps(row) for row in rows[-1:]])}
    run |= {"eventsLineCount": 0, "eventsTail": "[]", "logLineCount": 0}
    return {"model": {"bucket": run | {"summaryMetrics": json.dumps(summaries[-1] if summaries else {})}}}


@contextmanager
def serving():
    """A server that keeps what it is asked in `calls`: names of operations or paths, and what came with them.

    Set its `trouble` to a status such as "429", to "slow" or "down" to make it fail. Clear `is_answering` to delay it.
    Add a run's id to `deleted` to delete it. `refused` maps a part of a path to the status with which such
    uploads are dropped.
    """
    with Server(("127.0.0.1", 0), Handler) as server:
        server.calls, server.trials, server.trouble, server.is_closing = [], [], None, threading.Event()
        server.deleted = set()
        server.refused = {}
        server.deleted_status = 409
        server.is_answering = threading.Event()
        server.is_answering.set()
        thread = threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True)
        thread.start()
        try:
            yield server
        finally:
            server.is_closing.set()
            server.is_answering.set()
            server.shutdown()
            thread.join()


def environment(server, home):
    """The environment of a process that can reach this server alone: connections to others come here as well."""
    address = f"http://127.0.0.1:{server.server_port}"
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(home),
        "NETRC": str(home / "netrc"),
        "WANDB_API_KEY": "a" * 40,
        "WANDB_BASE_URL": address,
        "WANDB_ERROR_REPORTING": "false",
        "WANDB_MODE": "online",
        "HTTP_PROXY": address,
        "HTTPS_PROXY": address,
        "NO_PROXY": "127.0.0.1",
    }
