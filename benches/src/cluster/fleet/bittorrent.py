"""One BitTorrent peer of the fleet benchmark: bittorrent.py ADDRESS DIRECTORY.

Reads one command per line, and answers each with "ok":
  create PATH TORRENT   hash PATH and write the torrent
  seed TORRENT          serve the data, which is known to be complete
  fetch TORRENT         download, reusing any existing data
  connect ADDRESS...    connect to these peers
  status                answer "done" instead if all data is verified and written
"""
import os
import sys
import time

import libtorrent as lt

PORT = 6881
address, directory = sys.argv[1:]
session = lt.session({
    "listen_interfaces": f"{address}:{PORT}",
    "enable_dht": False,
    "dht_bootstrap_nodes": "",
    "enable_lsd": False,
    "enable_upnp": False,
    "enable_natpmp": False,
    # uTP yields to other traffic, and would leave the links partly idle.
    "enable_outgoing_utp": False,
    "enable_incoming_utp": False,
    "unchoke_slots_limit": -1,
    "min_reconnect_time": 1,
    # Short queues keep the peers from asking the source for the same pieces.
    "request_queue_time": 1,
    "send_not_sent_low_watermark": 32768,
})
handle = None


def create(path, torrent):
    files = lt.file_storage()
    lt.add_files(files, path)
    piece_bytes = 16384
    while files.total_size() > 1024 * piece_bytes:
        piece_bytes *= 2
    creator = lt.create_torrent(files, piece_bytes, lt.create_torrent.v1_only)
    creator.set_priv(True)
    lt.set_piece_hashes(creator, os.path.dirname(path))
    with open(torrent, "wb") as output:
        output.write(lt.bencode(creator.generate()))


def add(torrent, flags):
    global handle
    if handle:
        session.remove_torrent(handle)
    parameters = lt.add_torrent_params()
    parameters.ti = lt.torrent_info(torrent)
    parameters.save_path = directory
    parameters.flags = flags
    handle = session.add_torrent(parameters)


for line in sys.stdin:
    command, *words = line.split()
    answer = "ok"
    if command == "create":
        create(*words)
    elif command in ("seed", "fetch"):
        add(words[0], lt.torrent_flags.seed_mode if command == "seed" else 0)
        # A peer refuses connections while it checks its files.
        while handle.status().state in (lt.torrent_status.checking_resume_data, lt.torrent_status.checking_files):
            time.sleep(0.01)
    elif command == "connect":
        for peer in words:
            handle.connect_peer((peer, PORT))
    elif command == "status" and handle.status().state == lt.torrent_status.seeding:
        answer = "done"
    print(answer, flush=True)
