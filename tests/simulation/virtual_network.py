"""Byte streams and a meeting place between simulated machines. The product's `Connections` run on top of them."""

from collections import defaultdict, deque

from virtual_world import Killed, Signal

from distsgd.core.network.dialling import Link

PLACE = -1  # its rank in the tables of the network
PACKET, WINDOW = 1460, 1 << 16  # bytes
REQUEST_S = 10.0  # a request to a place that is silent fails after so long


class Network:
    """With a `host`, that rank's process runs the place. It then freezes with it, and forgets all when it dies."""

    def __init__(self, world, delay_s, bandwidth, relayed=(), host=None):
        self.world, self.delay_s, self.bandwidth = world, delay_s, bandwidth
        self.upload = bandwidth  # to the place
        self.relayed, self.host = relayed, host  # the ranks that can only connect through the place
        self.processes, self.diallers, self.values = {}, {}, {}
        self.cut_until_s = defaultdict(float)  # by (sender, receiver)
        self.refuses_until_s = 0.0
        self.bytes_sent = defaultdict(int)  # by rank
        self.on_messages = defaultdict(deque)  # by rank: what happens at its next messages, heartbeats aside

    def is_open(self, sender, receiver):
        if self.host is not None and PLACE in (sender, receiver):
            host = self.processes.get(self.host)
            if host is None or host.is_dead or host.frozen_until_s > self.world.time_s:
                return False
            if self.host in (sender, receiver):
                return True
            sender, receiver = (self.host if each == PLACE else each for each in (sender, receiver))
        return self.cut_until_s[sender, receiver] <= self.world.time_s

    def hops(self, sender, receiver):
        is_relayed = sender in self.relayed or receiver in self.relayed
        return [(sender, PLACE), (PLACE, receiver)] if is_relayed else [(sender, receiver)]

    def kill(self, process, hangs_up):
        """A machine that loses its power does not hang up."""
        process.is_dead = True
        for socket in process.sockets if hangs_up else ():
            socket.shutdown()
        if process.rank == self.host:
            self.values.clear()
            for socket in (socket for each in self.processes.values() for socket in each.sockets):
                if len(socket.hops) > 1:
                    socket.shutdown()


class Socket:
    """One end of a connection. Like TCP, it keeps the order, and a cut only delays what was sent."""

    def __init__(self, network, process, hops, random):
        self.network, self.world, self.process, self.hops, self.random = network, network.world, process, hops, random
        self.other, self.is_closed, self._changed = None, False, Signal(network.world)
        self._arrived, self._under_way, self._free_s = deque(), deque(), 0.0
        process.sockets.append(self)

    def sendall(self, data):
        data = bytes(data)
        if b'["beat"]' not in data[:16] and (actions := self.network.on_messages[self.process.rank]):
            self.world.at(self.world.time_s, actions.popleft())
        for start in range(0, len(data), PACKET):
            self._changed.wait_for(lambda: self.is_closed or len(self._under_way) * PACKET < WINDOW)
            if self.is_closed:
                raise BrokenPipeError
            self._post(data[start : start + PACKET])

    def recv_into(self, buffer):
        self._changed.wait_for(lambda: self._arrived or self.is_closed)
        if self.is_closed or not self._arrived[0]:
            return 0
        packet = self._arrived.popleft()
        count = min(len(packet), len(buffer))
        buffer[:count] = packet[:count]
        if count < len(packet):
            self._arrived.appendleft(packet[count:])
        return count

    def shutdown(self, how=None):
        if not self.is_closed:
            self.is_closed = True
            self._post(b"")
            self._changed.notify_all()

    def _post(self, packet):
        network = self.network
        network.bytes_sent[self.process.rank] += len(packet)
        self._free_s = max(self._free_s, self.world.time_s) + len(packet) / network.bandwidth
        due_s = self._free_s + len(self.hops) * network.delay_s * self.random.uniform(0.5, 1.5)
        self._under_way.append((due_s, packet))
        if len(self._under_way) == 1:
            self.world.at(due_s, self._deliver)

    def _deliver(self):
        if not all(self.network.is_open(*hop) for hop in self.hops) and not (self.is_closed and self.other.is_closed):
            self.world.at(self.world.time_s + self.random.uniform(0.2, 1), self._deliver)
            return
        was_full = len(self._under_way) * PACKET >= WINDOW
        self.other._arrived.append(self._under_way.popleft()[1])
        self.other._changed.notify_all()
        if was_full:
            self._changed.notify_all()
        if self._under_way:
            self.world.at(max(self.world.time_s, self._under_way[0][0]), self._deliver)


class Dialler:
    """Takes the place of the product's `Dialler`."""

    port = 1

    def __init__(self, network, name, address, relay, use, others):
        self.network, self.world, self.name, self.use = network, network.world, name, use
        self.process, self.is_closed = network.world.running.process, False
        self._links, self.dialled = defaultdict(Link), set()
        network.diallers[name] = self

    def start(self):
        pass

    def close(self):
        self.is_closed = True

    def link(self, name):
        return self._links[name]

    def wants(self, name):
        return self.link(name).is_wanted and not (self.is_closed or self.process.is_dead)

    def dial(self, name, addresses):
        self.dialled.add(name)
        self.world.spawn(self._keep_dialling, self.network.diallers[name], addresses[0])

    def _keep_dialling(self, other, address):
        ends = self.process.rank, other.process.rank
        hops = self.network.hops(*ends) + self.network.hops(*ends[::-1])
        while self.wants(other.name):
            self.world.sleep(4 * len(hops) * self.network.delay_s)
            answers = other.wants(self.name) and other.process.frozen_until_s <= self.world.time_s
            is_met = len(hops) == 2 or self.name in other.dialled  # a relay forms when both ask for it
            if answers and is_met and self.wants(other.name) and all(self.network.is_open(*hop) for hop in hops):
                self._connect(other)
            elif self.wants(other.name):
                self.link(other.name).errors[address] = "timed out"
                self.world.sleep(1)

    def _connect(self, other):
        pairs, sockets = [(self, other), (other, self)], []
        for own, far in pairs:
            hops = self.network.hops(own.process.rank, far.process.rank)
            own.link(far.name).is_wanted, own.link(far.name).is_relayed = False, len(hops) > 1
            sockets.append(Socket(self.network, own.process, hops, self.world.stream(own.name, far.name)))
            self.world.start(own.process, own.use, far.name, sockets[-1])
        sockets[0].other, sockets[1].other = sockets[1], sockets[0]


class Store:
    """One process's way to the meeting place. A request may take effect although its answer gets lost."""

    poll_s, relays, relay = 0.0, True, None

    def __init__(self, network):
        self.network, self.world, self.rank = network, network.world, network.world.running.process.rank
        self.is_here = network.host == self.rank

    def __str__(self):
        return "the place"

    def get(self, key):
        value = self._ask(lambda values: values.get(key))
        if value and key.startswith("probes/"):  # as if the place were at the far end of a worker's link
            self.world.sleep(len(value) / self.network.bandwidth)
        return value

    def put(self, key, value):
        self._ask(lambda values: values.update({key: value}), len(value))

    def create(self, key, value):
        return self._ask(lambda values: values.setdefault(key, value) == value)

    def delete(self, key):
        self._ask(lambda values: values.pop(key, None))

    def names(self, folder):
        prefix = f"{folder}/" * bool(folder)

        def inside(values):
            return sorted({key[len(prefix) :].partition("/")[0] for key in values if key.startswith(prefix)})

        return self._ask(inside)

    def close(self):
        pass

    def _ask(self, request, nbytes=0):
        if self.world.is_over:
            raise Killed
        self._travel(self.rank, PLACE, nbytes // PACKET * PACKET / self.network.upload)
        if self.network.refuses_until_s > self.world.time_s:
            raise ConnectionRefusedError("Connection refused")
        answer = request(self.network.values)
        self._travel(PLACE, self.rank, 0)
        return answer

    def _travel(self, sender, receiver, sending_s):
        self.world.sleep(0 if self.is_here else self.network.delay_s + sending_s)
        deadline_s = self.world.time_s + REQUEST_S
        while not self.network.is_open(sender, receiver):
            if self.world.time_s > deadline_s:
                raise TimeoutError("timed out")
            self.world.sleep(0.5)
