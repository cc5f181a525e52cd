FROM busybox
RUN echo built for the shop >/www/index.html
