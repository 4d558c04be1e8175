/* SPDX-License-Identifier: Apache-2.0 */
/* This node of raftguard::program has a small state, for test_cpp_node.py. A client's line is the
 * new size of that state, and any other line crashes apply(). snapshot() and restore() throw while a
 * file of their name exists. */
#include <raftguard/main.hpp>

#include <sys/socket.h>
#include <unistd.h>

struct blob
{
    std::string bytes;

    std::size_t apply(std::string_view size)
    {
        return bytes.assign(std::stoul(std::string(size)), 'x').size();
    }
    std::uint64_t digest() const
    {
        return bytes.size();
    }
    std::string snapshot() const
    {
        return access("snapshot", F_OK) != 0 ? bytes : throw std::runtime_error("no ink\nforged");
    }
    static blob restore(std::string_view saved)
    {
        return access("restore", F_OK) != 0 ? blob{std::string(saved)}
                                            : throw std::runtime_error("no glasses\nforged");
    }
};

static void serve(raftguard::service_ref<blob> service, int listener)
{
    for (int fd; (fd = accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)) >= 0; close(fd)) {
        std::string line;
        for (char c; read(fd, &c, 1) == 1 && c != '\n';) {
            line += c;
        }
        try {
            dprintf(fd, "%zu\n", service.submit(line).get());
        } catch (const std::system_error &e) {
            dprintf(fd, "%s\n", e.what());
        }
    }
}

int main(int argc, char **argv)
{
    blob engine;
    raftguard::program<blob> program(engine);
    program.serve = serve;
    return program.run(argc, argv);
}
