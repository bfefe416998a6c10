// A preload library that gives a process the network view of a container, on loopback addresses.
//
// CONTAINER_IP     replaces 0.0.0.0 in bind() and 127.0.0.1 in connect()
// CONTAINER_HOSTS  a file of "NAME IP DELAY_MS" lines, which is read at each lookup and replaces DNS

#include <arpa/inet.h>
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define EXPORT __attribute__((visibility("default")))

static int with_own_ip(const char *call, in_addr_t replaced, int fd, const struct sockaddr *address, socklen_t size) {
    int (*real)(int, const struct sockaddr *, socklen_t) = dlsym(RTLD_NEXT, call);
    if (address->sa_family != AF_INET) return real(fd, address, size);
    struct sockaddr_in own = *(const struct sockaddr_in *)address;
    if (own.sin_addr.s_addr == htonl(replaced)) inet_pton(AF_INET, getenv("CONTAINER_IP"), &own.sin_addr);
    return real(fd, (const struct sockaddr *)&own, sizeof own);
}

EXPORT int bind(int fd, const struct sockaddr *address, socklen_t size) {
    return with_own_ip("bind", INADDR_ANY, fd, address, size);
}

EXPORT int connect(int fd, const struct sockaddr *address, socklen_t size) {
    return with_own_ip("connect", INADDR_LOOPBACK, fd, address, size);
}

EXPORT int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) =
        dlsym(RTLD_NEXT, "getaddrinfo");
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = hints ? hints->ai_socktype : 0};
    if (!name || !strcmp(name, "localhost")) return real("127.0.0.1", service, &numeric, found);
    char listed[256], ip[16];
    int delay_ms, is_found = 0;
    FILE *hosts = fopen(getenv("CONTAINER_HOSTS"), "r");
    while (hosts && !is_found && fscanf(hosts, "%255s %15s %d", listed, ip, &delay_ms) == 3) {
        is_found = !strcmp(listed, name);
    }
    if (hosts) fclose(hosts);
    if (!is_found) return EAI_NONAME;
    usleep(delay_ms * 1000);
    return real(ip, service, &numeric, found);
}
